from django.http import HttpRequest, JsonResponse

from .models import Visit


def index(request: HttpRequest) -> JsonResponse:
    Visit.objects.create()
    return JsonResponse({"message": "Hello", "visits": Visit.objects.count()})
