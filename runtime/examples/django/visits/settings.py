ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["visits"]
ROOT_URLCONF = "visits.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# The driver takes the host, the port and the user from the PG… variables.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "visits"}}

LOGGING = {
    "version": 1,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}
